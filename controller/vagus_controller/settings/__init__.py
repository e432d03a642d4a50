"""Settings that change while the controller runs, through a reload, the web page or `vagusctl`."""
