apiVersion: v2
name: sixfold
description: PostgreSQL or MySQL on Aurora's architecture, as three machines with one pod in each zone
type: application
version: 0.1.0
