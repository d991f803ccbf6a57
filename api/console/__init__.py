"""The console in the browser. static/ holds the page, which asks for everything else through actions.py."""
