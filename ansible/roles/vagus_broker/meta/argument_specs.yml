---
argument_specs:
  main:
    short_description: A dedicated mosquitto service, separate from any other on the machine
    description: TLS only, with a memory limit, and a user per node that can write only its own topics.
    options:
      vagus_broker_addresses:
        type: list
        elements: str
        default: []
        description: >-
          Public addresses or names of the broker. If it is also a node, its backup and Tailscale addresses are added
          automatically.
      vagus_broker_port:
        type: int
        default: 8883
        description: >-
          The broker's TCP port, which uses TLS.
      vagus_broker_certificate_file:
        type: path
        default: ""
        description: >-
          Your own certificate and chain, on the control machine, instead of one from the fleet's CA. It must cover all
          of the broker's addresses.
      vagus_broker_key_file:
        type: path
        default: ""
        description: That certificate's key, on the control machine.
      vagus_broker_ca_file:
        type: path
        default: ""
        description: The CA that signed that certificate, on the control machine.
      vagus_broker_max_connections:
        type: int
        default: 2000
        description: Maximum number of concurrent clients.
      vagus_broker_memory_max:
        type: str
        default: 256M
        description: The broker's memory limit in systemd.
      vagus_broker_home_assistant:
        type: bool
        default: false
        description: >-
          Create a `homeassistant` user that can read the controller's Home Assistant topics. Its password is in the
          secrets file.
