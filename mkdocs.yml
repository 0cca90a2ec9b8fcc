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
  - Begin:
      - Quick start: quickstart.md
      - Consistency: consistency.md
  - Use:
      - Python clients: client.md
      - HTTP: http.md
      - Command line: command-line.md
      - Clusters for tests: pytest.md
  - Run:
      - Operations: operations.md
      - Upgrade: upgrade.md
      - Compatibility: compatibility.md
      - Security: security.md
      - systemd, Docker, Kubernetes: deploy.md
      - Options: options.md
      - Limits: limits.md
      - Dashboard: page.md
      - Metrics: metrics.md
      - Logs: logs.md
      - Traces: tracing.md
      - Troubleshooting: troubleshooting.md
  - Inside:
      - Architecture: ARCHITECTURE.md
      - Internals: internals.md
      - Benchmarks: benchmarks/index.md
      - Client protocol: protocol.md
      - Decisions: decisions.md
      - Terms: terms.md
      - Simulation: testing.md
      - Chaos: chaos.md
      - Contributing: CONTRIBUTING.md
      - Changelog: CHANGELOG.md
