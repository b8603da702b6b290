# Builds and installs the packages on each platform, and builds and starts the container image. A tag
# also drafts a release with their files.
# Nothing is uploaded to a package registry. `.ci/soak actionlint` checks this file.
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  package:
    strategy:
      fail-fast: false
      matrix:
        # The binary needs the glibc that it was built with, and the runners' is newer than Debian 12's.
        include:
          - runner: ubuntu-24.04
            image: rust:1.95.0-bookworm
          - runner: ubuntu-24.04-arm
            image: rust:1.95.0-bookworm
          - runner: macos-15-intel
          - runner: macos-15
    name: Package on ${{ matrix.runner }}
    runs-on: ${{ matrix.runner }}
    container:
      # Without an image, the job runs on the runner itself.
      image: ${{ matrix.image }}
      options: --init
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v5
        with:
          # The changelog lists the commits since the previous tag.
          fetch-depth: 0
          persist-credentials: false

      - name: Check that the tag names the version
        if: github.ref_type == 'tag'
        run: |
          if ! grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml; then
            echo "::error::the tag $GITHUB_REF_NAME differs from the version in Cargo.toml"
            exit 1
          fi

      - name: Install the tools for Linux
        if: runner.os == 'Linux'
        run: |
          apt-get update -qq
          apt-get install -y -qq --no-install-recommends npm python3-pip python3-venv
          git config --global --add safe.directory "$GITHUB_WORKSPACE"

      - name: Install the tools for macOS
        if: runner.os == 'macOS'
        run: brew install bash coreutils gnu-sed gnu-tar

      - name: Install the toolchain of rust-toolchain.toml
        run: rustup toolchain install --no-self-update

      # Without these tools, .ci/package would only warn, and build a slower binary.
      - name: Check the tools of profile-guided optimisation
        run: .ci/build-pgo --check-tools

      - name: Check that the tests compile
        run: cargo check --locked --workspace --all-targets

      - name: Build the packages
        run: .ci/package

      - name: Install the packages, and run the tour and the demo
        run: python3 tests/package/install.py target/dist

      - uses: actions/upload-artifact@v6
        with:
          name: ${{ matrix.runner }}
          path: target/dist/quorate*
          if-no-files-found: error

  # The job `package` builds the Python wheels for glibc and macOS. These platforms have no binary.
  musl-wheel:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    name: Python wheel for musl on ${{ matrix.runner }}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false

      # The actions of a job cannot run in an Alpine container on ARM.
      - name: Build the wheel, and load its core
        run: |
          docker run --rm --volume "$PWD:/source" --workdir /source rust:1.95.0-alpine sh -ec '
            apk add --quiet bash build-base coreutils linux-headers py3-pip
            host/clients/python/package target/dist wheel
            pip install --quiet --no-deps --target /tmp/installed target/dist/*.whl
            PYTHONPATH=/tmp/installed python3 -c "import _quorate_core"'

      - uses: actions/upload-artifact@v6
        with:
          name: musl-wheel-${{ matrix.runner }}
          path: target/dist/quorate*
          if-no-files-found: error

  windows-wheel:
    name: Python wheel for Windows
    runs-on: windows-2025
    timeout-minutes: 60
    env:
      # aws-lc-sys would otherwise need the assembler NASM.
      AWS_LC_SYS_PREBUILT_NASM: 1
      PYTHONUTF8: 1
    steps:
      - name: Keep the line endings of the scripts
        run: git config --global core.autocrlf false

      - uses: actions/checkout@v5
        with:
          persist-credentials: false

      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"

      - name: Install the toolchain of rust-toolchain.toml
        run: rustup toolchain install --no-self-update

      - name: Build the wheel, and load its core
        run: |
          host/clients/python/package target/dist wheel
          python -m pip install --quiet target/dist/*.whl
          python -c "import _quorate_core; from quorate import Client, Worker"

      - uses: actions/upload-artifact@v6
        with:
          name: windows-wheel
          path: target/dist/quorate*
          if-no-files-found: error

  image:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    name: Container image on ${{ matrix.runner }}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false

      - name: Build the image that the Kubernetes manifest names
        run: |
          image=$(sed -n 's/^ *image: //p' host/deploy/kubernetes.yaml)
          version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml)
          docker build --file host/deploy/Dockerfile --tag "$image" --tag "$image:$version" .
          echo "IMAGE=$image" >>"$GITHUB_ENV"
          echo "VERSION=$version" >>"$GITHUB_ENV"

      - name: Run the demo in the image
        run: docker run --rm "$IMAGE" demo

      - name: Save the image
        run: |
          docker save "$IMAGE:latest" "$IMAGE:$VERSION" | gzip >"quorate-$VERSION-$(uname -m)-image.tar.gz"

      - uses: actions/upload-artifact@v6
        with:
          name: image-${{ matrix.runner }}
          path: quorate-*-image.tar.gz
          if-no-files-found: error

  draft:
    name: Draft the release
    if: github.ref_type == 'tag'
    needs: [package, musl-wheel, windows-wheel, image]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          path: platforms

      - name: Upload the files
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          mkdir dist
          cd dist
          # Every platform builds the portable packages, and one copy is kept. GitHub would rename
          # a file with the `~` of a Debian pre-release, which its checksum would then not name.
          for file in ../platforms/*/*; do cp "$file" "$(basename "$file" | tr '~' .)"; done
          sha256sum quorate* >SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --generate-notes ./*
