"""The same shop for each web framework. Each site imports the settings of the manual as the module `recipe`."""
