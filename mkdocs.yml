# The documentation site: make docs
site_name: dsgd_bench
site_description: Which distributed SGD algorithm reaches the target first on this cluster, and why?
docs_dir: docs
site_dir: build/site
use_directory_urls: false # pages can be read without a server, too
hooks: [docs/site/hooks.py]
strict: true
extra_css: [docs/site/style.css]

nav:
  - Start:
      - Overview: README.md
      - docs/results.md
      - docs/glossary.md
      - CHANGES.md
  - Use:
      - configs/README.md
      - docs/data.md
      - docs/graphs.md
      - docs/recommend.md
      - docs/simulation.md
      - docs/cluster.md
      - jobs/README.md
      - jobs/emulate/README.md
      - docs/gpu.md
      - docs/torch.md
      - contrib/README.md
  - Algorithms:
      - docs/algorithms.md
      - docs/your-own.md
      - docs/adding-an-algorithm.md
  - Python:
      - docs/python.md
      - docs/notebook.md
      - "dsgd_bench": docs/api/dsgd_bench.md
      - "dsgd_bench.algorithms.kit": docs/api/kit.md
      - "dsgd_bench.testing": docs/api/testing.md
  - Numbers:
      - docs/measuring.md
      - docs/statistics.md
      - docs/over-time.md
      - docs/sharing.md
      - docs/output.md
      - docs/trace-format.md
      - results/README.md
      - results/peers/README.md
  - Inside:
      - docs/architecture.md
      - docs/tests.md
      - CONTRIBUTING.md
      - SECURITY.md

# Nothing is loaded from elsewhere when a page is looked at.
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
