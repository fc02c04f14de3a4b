# A tag such as v0.1.0 creates a draft release with the wheel, the sdist and the images. A manual run only builds and tests them.
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash # turns on pipefail

jobs:
  package:
    strategy:
      matrix:
        python: [3.14-trixie, 3.15-trixie]
    runs-on: ubuntu-latest
    timeout-minutes: 60
    container: # see ci.yml for the reasons
      image: python:${{ matrix.python }}
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Compare the tag with the version
        if: github.ref_type == 'tag'
        run: diff <(echo "${GITHUB_REF_NAME#v}") <(python -c 'import ariacluster; print(ariacluster.__version__)')
      - run: scripts/test --wheel
      - uses: actions/upload-artifact@v5
        if: strategy.job-index == 0
        with:
          name: package
          path: dist/

  image:
    strategy:
      matrix:
        include:
          - { arch: amd64, runner: ubuntu-24.04 }
          - { arch: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: docker build --tag ariacluster .
      - name: Download a file with the image
        run: |
          mkdir downloads
          printf '%s\n' COMPOSE_FILE=compose.node.yaml "OWNER=$(id -u):$(id -g)" "DOWNLOADS=$PWD/downloads" > .env
          python3 -m http.server --bind 127.0.0.1 9000 &
          docker compose up --no-build --wait
          curl --fail --retry 5 http://127.0.0.1:8000/readyz
          docker compose exec -T node ariacluster add --watch http://127.0.0.1:9000/LICENSE
          cmp LICENSE downloads/LICENSE
      - run: docker save ariacluster | gzip > ariacluster-image-${{ matrix.arch }}.tar.gz
      - uses: actions/upload-artifact@v5
        with:
          name: image-${{ matrix.arch }}
          path: ariacluster-image-*.tar.gz

  draft:
    if: github.event_name == 'push'
    needs: [package, image]
    runs-on: ubuntu-latest
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v6
        with:
          path: dist
          merge-multiple: true
      - name: Create a draft with this version's part of the changelog
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          awk -v version="${GITHUB_REF_NAME#v}" '/^## / { inside = $2 == version; next } inside' CHANGELOG.md |
            gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes-file - dist/*
