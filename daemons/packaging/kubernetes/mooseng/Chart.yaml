apiVersion: v2
name: mooseng
description: The masters and chunkservers of a MooseNG cluster
version: 0.6.0
kubeVersion: ">=1.27.0-0"
