"""The web console. static/ holds the page, which requests everything else through actions.py.

The page consists of plain ES modules, with no build step; restart the api process after a change. static/uplot/ holds
three unchanged files of the npm package uplot 1.6.32, including its MIT licence.
"""
