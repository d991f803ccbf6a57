"""Rules for clusters: their specs, software, networks, proxies, imports, upgrades and regions. Pure."""
