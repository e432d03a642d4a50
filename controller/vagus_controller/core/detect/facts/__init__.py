"""Data types for the detectors' findings. `vagus_controller.text` has a renderer for each module."""
