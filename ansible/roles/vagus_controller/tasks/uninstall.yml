---
- name: The controller is stopped, and its files are gone
  vagus_apply:
    role: controller
    state: absent
