"""The checks that the owner adds on the page, with vagusctl or through the API."""
