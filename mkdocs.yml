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
  features: [content.code.copy, navigation.footer, navigation.sections, navigation.tabs, search.highlight]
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
  - Start:
      - Overview: README.md
      - getting-started.md
      - Installation: installation.md
      - Docker: docker.md
      - System service: system-service.md
  - Guides:
      - Download:
          - Web app: web-ui.md
          - Command line: downloads.md
          - Logins and cookies: logins.md
          - Folders: folders.md
          - Torrents and seeding: torrents.md
          - Torrents behind a VPN: vpn.md
          - Hugging Face models: models.md
          - Sonarr and aria2 clients: clients.md
      - Files:
          - Save to a NAS: nas.md
          - Copies and replicas: copies.md
          - Disk space: disks.md
      - Cluster:
          - Add and remove nodes: clustering.md
          - Tags: tags.md
          - Speed limits: limits.md
          - Firewalls and Tailscale: networks.md
          - Codes, tokens and password: security.md
          - HTTPS: https.md
          - Notifications: monitoring.md
          - Updates and backups: maintenance.md
      - Help:
          - troubleshooting.md
          - replace-a-machine.md
          - known-problems.md
  - How it works: how-it-works.md
  - Reference:
      - Overview: reference/README.md
      - reference/glossary.md
      - Commands and settings:
          - reference/cli.md
          - reference/api.md
          - reference/cluster-settings.md
          - reference/node-settings.md
          - reference/aria2-options.md
      - Rules:
          - reference/downloads.md
          - reference/download-states.md
          - reference/logins.md
          - reference/torrents.md
          - reference/files.md
          - reference/folders.md
          - reference/models.md
          - reference/clients.md
          - reference/cluster.md
          - reference/monitoring.md
          - reference/security.md
      - Systems:
          - reference/platforms.md
          - reference/benchmarks.md
  - Contributing: contributing.md
