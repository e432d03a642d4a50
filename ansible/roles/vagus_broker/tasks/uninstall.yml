---
- name: The broker is stopped, and its files are gone
  vagus_apply:
    role: broker
    state: absent
