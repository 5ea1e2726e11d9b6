# Builds the packages and the image for a version's tag, and attaches them to a draft of its release.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  packages:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    # The packages run on the Debian that builds them, and on later ones.
    container: rust:1-bookworm
    steps:
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$PWD"
      - name: Check that the tag is the programs' version
        run: grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: apt-get update && apt-get install -y --no-install-recommends build-essential debhelper
      - run: deploy/packages --version "${GITHUB_REF_NAME#v}" built
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: built

  image:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - run: |
          version=${GITHUB_REF_NAME#v}
          docker build --file deploy/Dockerfile --build-arg "GLOCKWORK_COMMIT=${GITHUB_SHA::8}" --tag "glockwork:$version" .
          docker run --rm "glockwork:$version" dlm --version
          docker save "glockwork:$version" | gzip >"glockwork-$version-image.tar.gz"
      - uses: actions/upload-artifact@v4
        with:
          name: image
          path: glockwork-*-image.tar.gz

  draft:
    needs: [packages, image]
    runs-on: ubuntu-latest
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          merge-multiple: true
      - run: |
          sha256sum -- glockwork-* >SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See CHANGELOG.md." glockwork-* SHA256SUMS
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
