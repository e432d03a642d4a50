"""What the detectors find, as data. `vagus_controller.text` has a renderer for each module."""
