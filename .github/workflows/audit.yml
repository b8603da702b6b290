# Checks the advisories and licences of all locked crates. It runs on a schedule, because a new
# advisory can affect a lock file that has not changed. `.ci/soak actionlint` checks this file.
name: Audit

on:
  schedule:
    - cron: "17 5 * * *"
  pull_request:
    paths: ["**/Cargo.lock", .cargo/deny.toml, .ci/audit, .github/workflows/audit.yml]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  audit:
    name: Advisories and licences
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false

      - name: Install Rust and cargo-deny
        run: |
          rustup toolchain install
          cargo install --locked cargo-deny@0.19.0

      - name: Check every lock file
        run: .ci/audit
