"""Build and test the packages of a release. Only the workflow in .github/workflows/release.yml publishes them."""
