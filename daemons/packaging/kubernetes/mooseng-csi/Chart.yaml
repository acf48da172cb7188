apiVersion: v2
name: mooseng-csi
description: The CSI driver that keeps claims in a MooseNG cluster
version: 0.6.0
kubeVersion: ">=1.27.0-0"
