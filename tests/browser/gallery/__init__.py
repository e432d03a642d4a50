"""The gallery: everything that vagus shows in typical situations. Run it with scripts/gallery."""
