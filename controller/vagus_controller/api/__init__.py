"""The controller's HTTP interface: the REST API, the stream of changes, metrics and the web page."""
