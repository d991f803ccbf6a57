"""The gateway: a proxy at the cluster endpoint that keeps sessions open through a failover or an
auto-pause.
"""
