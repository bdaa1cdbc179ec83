# A tag such as v0.3.0 pushes the image, and makes a draft of a release with all files.
name: release
on:
  push:
    tags: ["v*"]
permissions:
  contents: write
  packages: write
jobs:
  release:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    env:
      GH_TOKEN: ${{ github.token }}
      RUSTUP_TOOLCHAIN: "1.95"
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: sudo apt-get update && sudo apt-get install -y buildah musl-tools skopeo
      - uses: azure/setup-helm@v4
      - run: echo "IMAGE=ghcr.io/${GITHUB_REPOSITORY,,}" >> "$GITHUB_ENV"
      - run: cargo xtask release --image "$IMAGE"
      # The file exists only if the tag is the version in Cargo.toml.
      - name: Push the image
        run: |
          VERSION=${GITHUB_REF_NAME#v}
          skopeo login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<< "$GH_TOKEN"
          skopeo copy "oci-archive:target/publish/detcd-$VERSION-image-amd64.tar" "docker://$IMAGE:$VERSION"
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See CHANGELOG.md." target/publish/*
