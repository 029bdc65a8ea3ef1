# The changelog of the Debian and RPM packages. scripts/packages fills in the version and the date.
- semver: $VERSION
  date: $DATE
  packager: The Limpet authors <limpet-dev@users.noreply.github.com>
  deb: {urgency: medium, distributions: [stable]}
  changes:
    - note: The file changelog.gz in /usr/share/doc/limpet lists the changes.
