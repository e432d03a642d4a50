---
- name: Read which packages vagus installed
  ansible.builtin.slurp:
    src: /etc/vagus/packages
  register: _vagus_common_packages
  failed_when: false

- name: Check what is installed
  ansible.builtin.command: # noqa: command-instead-of-module
    argv: [dpkg-query, --show, "--showformat=${Package}\\n"]
  register: _vagus_common_packages_before
  changed_when: false
  check_mode: false

# Call apt-get directly: Ansible's apt module needs python3-apt, which may be missing.
- name: The packages that vagus installed are removed
  ansible.builtin.command: # noqa: command-instead-of-module
    argv: "{{ ['apt-get', 'purge', '--yes', '--quiet', '--option=DPkg::Lock::Timeout=120'] + removable }}"
  vars:
    removable: "{{ (_vagus_common_packages.content | default('') | b64decode).split() | intersect(_vagus_common_packages_before.stdout_lines) }}"
  changed_when: true
  when: removable | length > 0

# Debian's mosquitto package leaves its user behind, even when it is purged.
- name: The mosquitto user is removed
  ansible.builtin.user:
    name: mosquitto
    state: absent
  when:
    - _vagus_common_packages.content is defined
    - "'mosquitto' in (_vagus_common_packages.content | b64decode).split()"

- name: Settings, secrets, users and releases are gone
  vagus_apply:
    role: all
    state: absent
