# Pushing a tag such as v1.0.0-rc.1 publishes the images and creates a draft release with all artifacts.
# This workflow has never run.
name: release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
jobs:
  # A tag is a push, so this runs the jobs for every change, and not the nightly ones.
  tests:
    uses: ./.github/workflows/ci.yaml
  advisories:
    runs-on: ubuntu-24.04
    container:
      image: rust:1.100-bookworm
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
      - uses: mamba-org/setup-micromamba@v3
      - run: cargo xtask nightly --no-skips advisories
  # Each runner builds the artifacts for its own architecture.
  build:
    strategy:
      matrix:
        include:
          - { architecture: amd64, machine: ubuntu-24.04 }
          - { architecture: arm64, machine: ubuntu-24.04-arm }
    runs-on: ${{ matrix.machine }}
    timeout-minutes: 120
    env:
      RUSTUP_TOOLCHAIN: "1.100"
    steps:
      # The version string names the last commit that changed the sources, which needs the history.
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: sudo apt-get update && sudo apt-get install -y buildah help2man musl-tools
      - uses: azure/setup-helm@v5
      - run: cargo xtask release --image "ghcr.io/${GITHUB_REPOSITORY,,}"
      - uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.architecture }}
          path: target/publish
  publish:
    needs: [tests, advisories, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
      packages: write
      # Signing and storing the attestation.
      id-token: write
      attestations: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v7
      - run: sudo apt-get update && sudo apt-get install -y buildah
      - uses: actions/download-artifact@v8
        with:
          path: target
      # Both runners produce the chart and a checksum file.
      - name: Join the files
        run: |
          mv target/amd64 target/publish
          cd target/publish
          mv ../arm64/*arm64* .
          grep arm64 ../arm64/SHA256SUMS >> SHA256SUMS
          sha256sum --check SHA256SUMS
      # A private repository can store attestations only with GitHub Enterprise Cloud.
      - name: Attest the build provenance
        continue-on-error: ${{ github.event.repository.private }}
        uses: actions/attest-build-provenance@v4
        with:
          subject-path: target/publish/*
      # The files exist only if the tag matches the version in Cargo.toml.
      - name: Push the images
        run: |
          VERSION=${GITHUB_REF_NAME#v}
          buildah login --username "$GITHUB_ACTOR" --password-stdin ghcr.io <<< "$GH_TOKEN"
          sh packaging/join-images.sh "docker://ghcr.io/${GITHUB_REPOSITORY,,}:$VERSION" \
            "target/publish/detcd-$VERSION-image-"{amd64,arm64}.tar
      # A tag with a hyphen, such as v1.0.0-rc.1, is a prerelease.
      - name: Create the draft release
        run: |
          [[ $GITHUB_REF_NAME == *-* ]] && PRERELEASE=true || PRERELEASE=false
          gh release create "$GITHUB_REF_NAME" --draft --prerelease="$PRERELEASE" --verify-tag \
            --notes "See CHANGELOG.md." target/publish/*
