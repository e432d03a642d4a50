---
galaxy_info:
  author: the vagus engineers
  description: Prepares the vagus backup network
  license: Apache-2.0
  min_ansible_version: "2.16"
  platforms:
    - name: Debian
      versions: [bookworm, trixie]
dependencies: []
