repos:
  - repo: local
    hooks:
      - id: check
        name: formatting, style, types and import rules
        entry: scripts/check
        language: script
        # Types and import rules span files, so the script always checks the whole project.
        pass_filenames: false
        always_run: true
