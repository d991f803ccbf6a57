"""`sixfold import` and `cut-over`, for any engine. postgres/ and mysql/ have the engines' parts."""
