"""Data types that the core, the API and vagusctl share, and helpers that parse and format their values."""
