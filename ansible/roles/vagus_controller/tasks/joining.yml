---
- name: Check which release is offered to new nodes
  ansible.builtin.stat:
    path: "{{ _vagus_common_plan.controller.join.release }}/SHA256SUMS"
    checksum_algorithm: sha256
  register: _vagus_controller_offered

- name: This release is offered to new nodes
  when:
    - not ansible_check_mode
    - _vagus_controller_offered.stat.checksum | default('') != lookup('file', _vagus_common_plan.release_dir ~ '/SHA256SUMS', rstrip=false) | hash('sha256')
  block:
    - name: Create a temporary directory for packing
      ansible.builtin.tempfile:
        state: directory
        suffix: .vagus
      delegate_to: localhost
      become: false
      register: _vagus_controller_archive_dir
      changed_when: false

    - name: Pack the release
      ansible.builtin.command:
        argv: [tar, --create, "--file={{ _vagus_controller_archive_dir.path }}/release.tar", "--directory={{ _vagus_common_plan.release_dir }}", .]
      delegate_to: localhost
      become: false
      changed_when: false

    - name: The release directory is empty
      ansible.builtin.file:
        path: "{{ _vagus_common_plan.controller.join.release }}"
        state: "{{ item }}"
        owner: root
        group: root
        mode: "0755"
      loop: [absent, directory]

    - name: Unpack the release
      ansible.builtin.unarchive:
        src: "{{ _vagus_controller_archive_dir.path }}/release.tar"
        dest: "{{ _vagus_common_plan.controller.join.release }}"
        owner: root
        group: root
        mode: u=rwX,go=rX
  always:
    - name: Remove the archive
      ansible.builtin.file:
        path: "{{ _vagus_controller_archive_dir.path }}"
        state: absent
      delegate_to: localhost
      become: false
      when: _vagus_controller_archive_dir.path is defined
      changed_when: false
