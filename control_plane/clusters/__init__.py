"""The lifecycle of clusters, and the controllers that reconcile their instances."""
