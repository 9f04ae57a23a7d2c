# Publishes a release for every tag `vVERSION`: docs/releasing.md.
name: release

on:
  push:
    tags: ["v*"]

permissions: {}

jobs:
  build:
    strategy:
      matrix:
        include:
          - { architecture: amd64, runner: ubuntu-24.04 }
          - { architecture: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    permissions:
      contents: read
      packages: write
    # mmdebstrap mounts file systems.
    container:
      image: rust:1.95-bookworm
      options: --privileged
    defaults:
      run:
        shell: bash
    env:
      NAME: linux-${{ matrix.architecture }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false

      - name: Check that the tag is the version in Cargo.toml
        run: grep --fixed-strings --line-regexp "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml

      - uses: actions/setup-go@v6
        with:
          go-version: "1.26"
          cache: false

      - name: Install syft
        run: GOBIN=/usr/local/bin go install github.com/anchore/syft/cmd/syft@v1.44.0

      - name: Build
        run: >
          make release
          BUNDLE_REPOSITORY="ghcr.io/${GITHUB_REPOSITORY,,}/bundle"
          RELEASE_URL="$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/releases/download/$GITHUB_REF_NAME"

      - name: Push the bundle
        env:
          TOKEN: ${{ github.token }}
        run: |
          "dist/kayak-$NAME" bundle push "$(cat "dist/kayak-bundle-$NAME.txt")" \
            --authfile <(jq --null-input '{auths: {"ghcr.io": {username: env.GITHUB_ACTOR, password: env.TOKEN}}}')

      - name: Pull the bundle as a user would, without credentials
        run: KAYAK_CACHE_DIR=$(mktemp -d) "dist/kayak-$NAME" bundle pull

      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.architecture }}
          path: dist/
          compression-level: 0
          if-no-files-found: error

  publish:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v5

      - name: Merge the files of both architectures
        run: |
          mkdir dist
          cp amd64/* dist/
          cp arm64/* dist/
          sort --unique amd64/SHA256SUMS arm64/SHA256SUMS >dist/SHA256SUMS
          cd dist
          sha256sum --check --strict SHA256SUMS

      - name: Publish
        env:
          GH_TOKEN: ${{ github.token }}
        run: >
          gh release create "$GITHUB_REF_NAME" dist/* --repo "$GITHUB_REPOSITORY" --verify-tag --generate-notes
          --prerelease=${{ contains(github.ref_name, '-') }}
