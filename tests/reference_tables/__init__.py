"""Generates the tables in docs/reference from the code. Run it with `scripts/update-reference`.

A page marks the place of a table with two comments. The text outside them is written by hand:

    <!-- scripts/update-reference: NAME -->
    <!-- end -->

The package is in tests/, because it uses the tests' sample fleet to list the Prometheus metrics.
"""
