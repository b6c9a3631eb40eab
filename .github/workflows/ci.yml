name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:
    inputs:
      all:
        description: Run make test-all
        type: boolean
  schedule:
    - cron: "17 2 * * *"

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}-${{ github.event_name }}
  cancel-in-progress: true

env:
  TIER: ${{ (github.event_name == 'schedule' || inputs.all) && '--all' || '' }}

jobs:
  # The steps and their jobs are listed in .ci/run only.
  plan:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      jobs: ${{ steps.list.outputs.jobs }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - id: list
        run: echo "jobs=$(.ci/run ${TIER:+"$TIER"} --jobs)" >>"$GITHUB_OUTPUT"

  test:
    name: ${{ matrix.job }}, Python ${{ matrix.python }}
    needs: plan
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        job: ${{ fromJSON(needs.plan.outputs.jobs) }}
        # The oldest supported version, and the newest for which the tests' PyTorch exists.
        python: ["3.11", "3.14"]
        exclude: # ruff and mypy check the code against the oldest version
          - { job: lint, python: "3.14" }
    env:
      # Emulated GPUs need the CPU build of PyTorch, and their tests must not skip. Forks
      # get no repository variables, so neither setting may come from one.
      PIP_EXTRA_INDEX_URL: https://download.pytorch.org/whl/cpu
      DSGD_BENCH_TEST_EMULATED_GPUS: required
      COMMAND: .ci/run --job ${{ matrix.job }}
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version: ${{ matrix.python }}
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - name: Run the job as root, which the virtual hosts and Slurm need
        run: >-
          sudo --preserve-env=CI,PIP_EXTRA_INDEX_URL,DSGD_BENCH_TEST_EMULATED_GPUS
          env "PATH=$PATH" sh -c "$COMMAND $TIER"
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: logs-${{ matrix.job }}-${{ matrix.python }}
          path: |
            build/ci
            build/tests
