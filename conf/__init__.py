"""Server settings: YAML files and the frozen dataclasses built from them."""
