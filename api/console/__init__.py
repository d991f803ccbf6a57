"""The web console. static/ holds the page, which requests everything else through actions.py."""
