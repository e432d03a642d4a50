"""The checks that the owner has added on the controller: their orders, trials and results."""
