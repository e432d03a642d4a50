---
# Installs and activates the release. Set vagus_common_activate to false to install it without activating it.
- name: Read the release's version
  ansible.builtin.set_fact:
    _vagus_common_version: "{{ _vagus_common_plan.version }}"
    _vagus_common_target: "{{ _vagus_common_facts | vagus_target }}"
    _vagus_common_parts: "{{ _vagus_common_facts | vagus_parts(_vagus_common_plan.parts) }}"

- name: Read the release's installation record
  ansible.builtin.slurp:
    src: /opt/vagus/releases/{{ _vagus_common_version }}/vagus-release.json
  register: _vagus_common_record
  failed_when: false

- name: Show the release that would be installed
  ansible.builtin.debug:
    msg: "{{ _vagus_common_version }} would be installed"
  changed_when: true
  when:
    - ansible_check_mode
    - not _vagus_common_record | vagus_has_parts(_vagus_common_parts)

- name: The release is copied to the host
  when:
    - not ansible_check_mode
    - not _vagus_common_record | vagus_has_parts(_vagus_common_parts)
  block:
    - name: Create a temporary directory for packing
      ansible.builtin.tempfile:
        state: directory
        suffix: .vagus
      delegate_to: localhost
      become: false
      register: _vagus_common_archive_dir
      changed_when: false

    - name: Pack the files that this host needs
      ansible.builtin.command:
        argv:
          - tar
          - --create
          - --file={{ _vagus_common_archive_dir.path }}/release.tar
          - --directory={{ _vagus_common_plan.release_dir }}
          - --owner=root
          - --group=root
          - install-release
          - release.json
          - SHA256SUMS
          - locks
          - wheels/any
          - wheels/{{ _vagus_common_target | regex_replace('-.*', '') }}
      delegate_to: localhost
      become: false
      changed_when: false

    - name: Create a temporary directory on the host
      ansible.builtin.file:
        path: "{{ item }}"
        state: directory
        owner: root
        group: root
        mode: "0755"
      loop:
        - /opt/vagus
        - /opt/vagus/incoming

    - name: Unpack the release
      ansible.builtin.unarchive:
        src: "{{ _vagus_common_archive_dir.path }}/release.tar"
        dest: /opt/vagus/incoming
        owner: root
        group: root

    - name: The release is installed next to the existing ones, offline
      ansible.builtin.command:
        argv:
          - "{{ _vagus_common_plan.vars.vagus_python }}"
          - /opt/vagus/incoming/install-release
          - --release=/opt/vagus/incoming
          - --parts={{ (['agent'] + _vagus_common_parts) | unique | join(',') }}
      register: _vagus_common_installed
      changed_when: (_vagus_common_installed.stdout | from_json).changed

    - name: The release installer is copied to /opt/vagus
      ansible.builtin.copy:
        src: "{{ _vagus_common_plan.release_dir }}/install-release"
        dest: /opt/vagus/install-release
        owner: root
        group: root
        mode: "0755"
  always:
    - name: Remove the unpacked files
      ansible.builtin.file:
        path: /opt/vagus/incoming
        state: absent
      changed_when: false

    - name: Remove the archive
      ansible.builtin.file:
        path: "{{ _vagus_common_archive_dir.path }}"
        state: absent
      delegate_to: localhost
      become: false
      when: _vagus_common_archive_dir.path is defined
      changed_when: false

- name: The release is active
  ansible.builtin.command:
    argv:
      - "{{ _vagus_common_plan.vars.vagus_python }}"
      - /opt/vagus/install-release
      - --activate={{ _vagus_common_version }}
      - --keep={{ _vagus_common_plan.vars.vagus_keep_releases }}
  register: _vagus_common_active
  changed_when: (_vagus_common_active.stdout | from_json).changed
  when:
    - not ansible_check_mode
    - vagus_common_activate | default(true)

- name: Show the installer's notes
  ansible.builtin.debug:
    msg: "{{ (_vagus_common_active.stdout | from_json).notes }}"
  when: (_vagus_common_active.stdout | default('{}', true) | from_json).notes is defined
