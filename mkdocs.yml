# The documentation site: make docs
site_name: dsgd_bench
site_description: An MPI benchmarking suite for distributed SGD algorithms
docs_dir: docs
site_dir: build/site
use_directory_urls: false # so that the pages work without a web server
hooks: [docs/site/hooks.py]
strict: true
extra_css: [docs/site/style.css]

nav:
  - Getting started:
      - Overview: README.md
      - Installation: docs/getting-started/installation.md
      - A first study: docs/getting-started/first-study.md
      - Your own data and model: docs/how-to/own-problem.md
      - Reading a report: docs/getting-started/reading-a-report.md
      - Upgrading: docs/getting-started/upgrading.md
      - Changelog: CHANGES.md
  - How-to:
      - The sweep: docs/how-to/sweep.md
      - The sweep on GPUs: docs/how-to/sweep-large.md
      - Study files and sweeps: configs/README.md
      - The standard benchmark: docs/how-to/standard.md
      - Finding a slow node: docs/how-to/slow-node.md
      - Stragglers and slow links: docs/how-to/slowdowns.md
      - Messages of a large model: docs/how-to/large-messages.md
      - Failures in a study: docs/how-to/failures.md
      - Hyperparameter tuning: docs/how-to/tuning.md
      - The papers at full size: docs/how-to/recipes.md
      - Machine files: jobs/README.md
      - Clusters and Slurm: docs/how-to/cluster.md
      - Trials that last for days: docs/how-to/long-trials.md
      - Workers of several ranks, FSDP: docs/how-to/groups.md
      - Emulated clusters: jobs/emulate/README.md
      - Simulation: docs/how-to/simulation.md
      - Machine profiles: docs/how-to/profiles.md
      - Sample efficiency: docs/how-to/efficiency.md
      - Choosing an algorithm: docs/how-to/recommend.md
      - Regression tracking: docs/how-to/regression-tracking.md
      - Sharing results: docs/how-to/sharing.md
      - Plug-ins: docs/how-to/plugins.md
      - PyTorch:
          - Workloads: docs/how-to/workloads.md
          - Optimizers: docs/how-to/optimizers.md
          - Training loops: docs/how-to/training-loop.md
          - Trainer, Lightning and Accelerate: docs/how-to/frameworks.md
          - Checkpoints: docs/how-to/checkpoints.md
          - Elastic training: docs/how-to/elastic.md
          - Load balancing: docs/how-to/load-balancing.md
      - GPUs: docs/how-to/gpu.md
      - Python: docs/how-to/python.md
      - Example notebook: docs/how-to/notebook.md
      - Packaging and test harnesses: contrib/README.md
      - Troubleshooting: docs/how-to/troubleshooting.md
  - Reference:
      - Commands: docs/reference/commands.md
      - Study keys: docs/reference/study-keys.md
      - Machine keys: docs/reference/machine-keys.md
      - Result columns: docs/reference/result-columns.md
      - Figures: docs/reference/figures.md
      - Trace variables: docs/reference/trace-variables.md
      - docs/reference/algorithms.md # no title: hooks.py inserts the algorithm pages after this entry
      - Data sets: docs/reference/data.md
      - Output and exit codes: docs/reference/output.md
      - Limits: docs/reference/limits.md
      - Trace format: docs/reference/trace-format.md
      - Archive format: docs/reference/archive-format.md
      - Glossary: docs/reference/glossary.md
      - Python API:
          - Public interface: docs/reference/public-interface.md
          - "dsgd_bench": docs/reference/api/dsgd_bench.md
          - "dsgd_bench.algorithms.kit": docs/reference/api/kit.md
          - "dsgd_bench.pytorch": docs/reference/api/pytorch.md
          - "dsgd_bench.testing": docs/reference/api/testing.md
  - Explanation:
      - Measurement method: docs/explanation/measuring.md
      - Several commands in one folder: docs/explanation/selection.md
      - Learning-rate convention: docs/explanation/learning-rate.md
      - MPI transport: docs/explanation/transport.md
      - Statistics: docs/explanation/statistics.md
      - Hours to target: docs/explanation/hours-to-target.md
      - The predictions of recommend: docs/explanation/sample-factors.md
      - Network model: docs/explanation/network-model.md
  - Results:
      - The sweep: docs/results/sweep.md
      - Standard benchmark: docs/results/standard.md
      - Time to a loss: docs/results/time-to-loss.md
      - The four papers: docs/results/papers.md
      - Which algorithm wins where: docs/results/leaderboard.md
      - Speed: docs/results/results.md
      - Accuracy of the predictions: docs/explanation/simulator-accuracy.md
      - Data files: results/README.md
  - Developers:
      - Architecture: docs/developers/architecture.md
      - Adding an algorithm: docs/developers/adding-an-algorithm.md
      - Testing: docs/developers/testing.md
      - Contributing: CONTRIBUTING.md
      - Compatibility fixtures: tests/integration/compat/README.md
      - Security: SECURITY.md

# The pages load no external resources.
theme:
  name: material
  font: false
  features:
    - content.code.copy
    - navigation.tabs
    - navigation.top
    - search.highlight
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      toggle: { icon: material/weather-night, name: Dark }
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      toggle: { icon: material/weather-sunny, name: Light }

plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          paths: [.]
          options:
            docstring_style: numpy
            heading_level: 2
            members_order: source
            separate_signature: true
            show_root_heading: true
            show_root_toc_entry: true
            show_signature_annotations: true

markdown_extensions:
  - admonition
  - pymdownx.highlight
  - pymdownx.superfences
  - tables
  - toc:
      permalink: true

validation:
  links:
    anchors: warn
    not_found: warn
    unrecognized_links: warn
  nav:
    omitted_files: warn
    not_found: warn
