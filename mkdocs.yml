# The documentation as a site: `make docs`. It loads nothing from elsewhere, so that it can be read without internet.
site_name: zdynamo
site_description: A leaderless, highly available key-value store
use_directory_urls: false # pages can be opened as files
strict: true

theme:
  name: material
  font: false
  features:
    - content.code.copy
    - navigation.sections
    - navigation.top
    - toc.follow
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      primary: blue grey
      toggle: {icon: material/weather-night, name: Dark}
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      primary: blue grey
      toggle: {icon: material/weather-sunny, name: Light}

plugins:
  - search

hooks:
  - tools/generate/site.py

markdown_extensions:
  - tables
  - toc:
      permalink: true
  - pymdownx.highlight
  - pymdownx.superfences

validation:
  nav:
    omitted_files: warn
    not_found: warn
  links:
    not_found: warn
    anchors: warn
    absolute_links: warn
    unrecognized_links: warn

nav:
  - Home: index.md
  - quickstart.md
  - consistency.md
  - Guide:
      - guide/python.md
      - guide/http.md
      - guide/cli.md
      - guide/testing.md
  - Operations:
      - operations/deploy.md
      - operations/scale-and-replace.md
      - operations/upgrade.md
      - operations/security.md
      - operations/monitoring.md
      - operations/troubleshooting.md
  - Reference:
      - reference/configuration.md
      - reference/metrics.md
      - reference/logs.md
      - reference/protocol.md
      - reference/limits.md
      - reference/compatibility.md
      - reference/glossary.md
      - reference/benchmarks.md
  - Design:
      - design/internals.md
      - design/decisions.md
      - design/verification.md
  - Project:
      - ARCHITECTURE.md
      - CONTRIBUTING.md
      - CHANGELOG.md
