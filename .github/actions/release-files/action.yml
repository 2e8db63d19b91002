name: Release files
description: Downloads the assembled release, and defines RELEASE and PYTHONPATH for `python3 -m package.publish`.

runs:
  using: composite
  steps:
    - uses: actions/download-artifact@v8
      with:
        name: release
        path: target/release-all
    - shell: bash
      run: |
        echo "RELEASE=$PWD/target/release-all" >>"$GITHUB_ENV"
        echo "PYTHONPATH=$PWD/ci" >>"$GITHUB_ENV"
