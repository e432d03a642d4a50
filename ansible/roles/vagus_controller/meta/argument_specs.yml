---
argument_specs:
  main:
    short_description: The controller, with page and API
    description: Settings are described in docs/configuration.md; names, keys and brokers come from the inventory.
    options:
      vagus_controller_name:
        type: str
        default: ""
        description: >-
          The controller's name, different from every node and other controller. Defaults to the host's name plus
          `-controller`.
      vagus_controller_settings:
        type: dict
        default: {}
        description: >-
          Any controller settings from docs/configuration.md, merged over the generated ones, such as `{failover: {mode:
          recommend}}`. Lists are replaced.
