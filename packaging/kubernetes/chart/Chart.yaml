apiVersion: v2
name: corewheel
description: Thread-per-core data engine that any Redis client can use
type: application
version: 0.4.0
appVersion: "0.4.0"
home: https://github.com/corewheel/corewheel
sources: [https://github.com/corewheel/corewheel]
kubeVersion: ">=1.25.0-0"
