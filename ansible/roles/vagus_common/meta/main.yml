---
galaxy_info:
  author: the vagus engineers
  description: Setup shared by all hosts of a vagus fleet
  license: Apache-2.0
  min_ansible_version: "2.16"
  platforms:
    - name: Debian
      versions: [bookworm, trixie]
dependencies: []
