"""Authentication and roles: users, sessions and API tokens. This package is independent of HTTP and of the fleet."""
