---
# A node that joined by a line has a unit for each service address. The addresses stay; vagus-addresses.service takes over.
- name: Find the join line's address units
  ansible.builtin.find:
    paths: [/etc/systemd/system, /etc/systemd/system/multi-user.target.wants]
    patterns: ["vagus-address@*.service"]
    file_type: any
  register: _vagus_agent_address_units

- name: The join line's address units are removed
  ansible.builtin.file:
    path: "{{ item }}"
    state: absent
  loop: "{{ _vagus_agent_address_units.files | map(attribute='path') }}"
