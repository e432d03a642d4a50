---
# Installs the Debian packages in vagus_common_packages. Newly installed packages, including dependencies, are recorded
# so that uninstall.yml removes only those.
- name: Check what is installed
  ansible.builtin.command: # noqa: command-instead-of-module
    argv: [dpkg-query, --show, "--showformat=${db:Status-Abbrev}${Package}\\n"]
  register: _vagus_common_packages_before
  changed_when: false
  check_mode: false

- name: Missing packages are installed
  vars:
    missing: "{{ vagus_common_packages | reject('in', _vagus_common_packages_before.stdout_lines | map('regex_replace', '^ii +', '')) }}"
  when: missing | length > 0
  block:
    - name: Show the packages that would be installed
      ansible.builtin.debug:
        msg: "{{ missing | join(', ') }} would be installed"
      changed_when: true
      when: ansible_check_mode

    - name: The packages are installed without starting their services
      ansible.builtin.script:
        cmd: install-packages {{ missing | join(' ') }}
      register: _vagus_common_installed_packages
      when: not ansible_check_mode
  always:
    - name: List the packages after installing
      ansible.builtin.command: # noqa: command-instead-of-module
        argv: [dpkg-query, --show, "--showformat=${db:Status-Abbrev}${Package}\\n"]
      register: _vagus_common_packages_after
      changed_when: false
      check_mode: false

    - name: The settings directory exists
      ansible.builtin.file:
        path: /etc/vagus
        state: directory
        owner: root
        group: root
        mode: "0755"

    # Append all names in one command. One task per package would take a minute on a distant host.
    - name: The newly installed packages are recorded
      ansible.builtin.command:
        argv: [tee, --append, /etc/vagus/packages]
        stdin: "{{ new_packages | map('regex_replace', '^ii +', '') | join('\n') }}"
      vars:
        new_packages: "{{ _vagus_common_packages_after.stdout_lines | difference(_vagus_common_packages_before.stdout_lines) | select('match', 'ii ') }}"
      changed_when: true
      when:
        - new_packages | length > 0
        - not ansible_check_mode
