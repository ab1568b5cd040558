# RELEASING.md describes the steps, and the settings that this needs on GitHub and PyPI.
# The jobs that compile and test cannot publish, and the jobs that publish compile nothing.
name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+*"]

permissions: {}

jobs:
  ci:
    uses: ./.github/workflows/ci.yml
    permissions:
      contents: read

  quickstart:
    uses: ./.github/workflows/quickstart.yml
    permissions:
      contents: read

  vulnerabilities:
    uses: ./.github/workflows/vulnerabilities.yml
    permissions:
      contents: read

  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    permissions:
      contents: read
    outputs:
      artifact: ${{ steps.upload.outputs.artifact-id }}
    # As in ci.yml, but without a cache: a release uses nothing that another run has built.
    container:
      image: golang:1.26-bookworm
      options: --privileged --init --cgroupns=host
      volumes: [/tmp, "/dev:/dev"]
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Check that the source has the tag's version
        run: |
          git config --global --add safe.directory "$PWD"
          tools/version set "${GITHUB_REF_NAME#v}"
          git diff --exit-code
          test "v$(tools/version)" = "$GITHUB_REF_NAME"
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: .ci/run packages
      - run: make release
      # Uploaded before the test and downloaded by its ID, so that the tests' many dependencies cannot replace it.
      - uses: actions/upload-artifact@v7
        id: upload
        with:
          name: dist
          path: dist/
          if-no-files-found: error
          compression-level: 0
      - run: make test-release

  publish:
    needs: [ci, quickstart, vulnerabilities, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    environment: release
    permissions:
      contents: write # the GitHub release
      packages: write # ghcr.io
      id-token: write # keyless signatures
      attestations: write # build provenance
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - uses: actions/download-artifact@v7
        with:
          artifact-ids: ${{ needs.build.outputs.artifact }}
          path: dist
      - name: Push and sign the images and the chart, and sign the checksums
        id: push
        run: make publish
        env:
          REGISTRY_USER: ${{ github.actor }}
          REGISTRY_PASSWORD: ${{ github.token }}
      # Not in the job build, which runs the tests' dependencies and so must not be able to sign.
      - name: Attest the provenance of every file
        uses: actions/attest@v4
        with:
          subject-checksums: dist/checksums.txt
      - name: Attest the provenance of the image
        uses: actions/attest@v4
        with:
          subject-name: ${{ steps.push.outputs.image }}
          subject-digest: ${{ steps.push.outputs.image-digest }}
      - name: Attest the provenance of the root image
        uses: actions/attest@v4
        with:
          subject-name: ${{ steps.push.outputs.root-image }}
          subject-digest: ${{ steps.push.outputs.root-image-digest }}
      - name: Attest the provenance of the chart
        uses: actions/attest@v4
        with:
          subject-name: ${{ steps.push.outputs.chart }}
          subject-digest: ${{ steps.push.outputs.chart-digest }}
      - name: Create the GitHub release
        run: |
          prerelease=false
          [[ $GITHUB_REF_NAME != *-* ]] || prerelease=true
          gh release create "$GITHUB_REF_NAME" dist/* --verify-tag --prerelease="$prerelease" --title "$GITHUB_REF_NAME" \
            --notes "See the [changelog]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md)."
        env:
          GH_TOKEN: ${{ github.token }}

  # Last, because PyPI never accepts a version twice.
  pypi:
    needs: [build, publish]
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    environment: pypi
    permissions:
      id-token: write # trusted publishing and attestations
    steps:
      - uses: actions/download-artifact@v7
        with:
          artifact-ids: ${{ needs.build.outputs.artifact }}
          path: dist
      - run: mkdir wheel && mv dist/*.whl wheel/
      - uses: pypa/gh-action-pypi-publish@release/v1
        with:
          packages-dir: wheel
