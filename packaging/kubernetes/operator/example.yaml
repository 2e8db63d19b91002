apiVersion: corewheel.io/v1alpha1
kind: CorewheelCluster
metadata:
  name: db
spec:
  image: corewheel
  version: 0.4.0
  groups: 1
  replicas: 3
  ports: {sql: 5433}
  storage: {size: 10Gi}
