# The documentation site; `scripts/docs` builds it with Zensical. It must load nothing from other hosts, so it has no web fonts,
# no `repo_url` (the theme would ask the forge for its stars) and no Mermaid diagrams (their script comes from a CDN).
site_name: Aria Cluster
site_dir: build/site
dev_addr: 127.0.0.1:4000    # the default is the port of a node
use_directory_urls: false   # so that the paths in <img> tags are the same as in the repository

theme:
  font: false
  logo: assets/icon.svg
  favicon: assets/icon.svg
  features: [content.code.copy, navigation.footer, navigation.sections, search.highlight]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      toggle: {icon: material/weather-night, name: Switch to dark mode}
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      toggle: {icon: material/weather-sunny, name: Switch to light mode}
extra_css: [assets/site.css]

markdown_extensions:
  - pymdownx.highlight: {pygments_lang_class: true}
  - pymdownx.superfences
  - toc: {permalink: true}

nav:
  - Overview: README.md
  - getting-started.md
  - Download:
      - web-ui.md
      - downloads.md
      - torrents.md
      - copies.md
      - folders.md
      - models.md
      - clients.md
      - tags.md
      - limits.md
      - monitoring.md
  - Run a cluster:
      - installation.md
      - security.md
      - clustering.md
      - replace-a-machine.md
      - troubleshooting.md
      - known-problems.md
  - Reference:
      - cli.md
      - api.md
      - cluster-settings.md
      - node-settings.md
      - download-states.md
      - aria2-options.md
      - benchmarks.md
