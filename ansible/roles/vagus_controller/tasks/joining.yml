---
- name: The certificate for joining nodes is installed
  ansible.builtin.copy:
    content: "{{ _vagus_common_plan.controller.join.certificate }}"
    dest: "{{ _vagus_common_plan.controller.join.certificate_file }}"
    owner: root
    group: vagus-controller
    mode: "0640"
    force: false
  no_log: true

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
    - name: A place where it is packed
      ansible.builtin.tempfile:
        state: directory
        suffix: .vagus
      delegate_to: localhost
      become: false
      register: _vagus_controller_packed
      changed_when: false

    - name: Pack the release
      ansible.builtin.command:
        argv: [tar, --create, "--file={{ _vagus_controller_packed.path }}/release.tar", "--directory={{ _vagus_common_plan.release_dir }}", .]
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
        src: "{{ _vagus_controller_packed.path }}/release.tar"
        dest: "{{ _vagus_common_plan.controller.join.release }}"
        owner: root
        group: root
        mode: u=rwX,go=rX
  always:
    - name: Remove the archive
      ansible.builtin.file:
        path: "{{ _vagus_controller_packed.path }}"
        state: absent
      delegate_to: localhost
      become: false
      when: _vagus_controller_packed.path is defined
      changed_when: false

- name: The units that create broker users for new nodes are installed
  ansible.builtin.copy:
    src: "{{ _vagus_common_plan.release_dir }}/systemd/{{ item }}"
    dest: /etc/systemd/system/{{ item }}
    owner: root
    group: root
    mode: "0644"
  loop: [vagus-provision.service, vagus-provision.path]

- name: Broker users are created automatically
  ansible.builtin.systemd_service:
    name: vagus-provision.path
    state: started
    enabled: true
    daemon_reload: true
  when: not ansible_check_mode
