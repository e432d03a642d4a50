"""Turns the detectors' verdicts into the fleet's problems, each with its impact and severity.

The web page, `vagusctl`, the metrics and the incidents all take their ratings from here. Only
`core/incidents` finds causes.
"""
