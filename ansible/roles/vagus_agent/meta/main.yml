---
galaxy_info:
  author: the vagus engineers
  description: Installs the vagus agent
  license: Apache-2.0
  min_ansible_version: "2.16"
  platforms:
    - name: Debian
      versions: [bookworm, trixie]
dependencies: []
