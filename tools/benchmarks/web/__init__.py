"""The cost of a web page with each session store and cache."""
