# Generated from the chart by `python3 ci/package/chart.py --write`, for use without Helm.
#
# kubectl create secret generic corewheel --from-literal=password="$(openssl rand -hex 24)"
# kubectl apply -f packaging/kubernetes/corewheel.yaml
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: corewheel
  labels:
    app.kubernetes.io/name: corewheel
    app.kubernetes.io/instance: "corewheel"
    app.kubernetes.io/version: "0.4.0"
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: corewheel
      app.kubernetes.io/instance: "corewheel"
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: corewheel
  labels:
    app.kubernetes.io/name: corewheel
    app.kubernetes.io/instance: "corewheel"
    app.kubernetes.io/version: "0.4.0"
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: corewheel
      app.kubernetes.io/instance: "corewheel"
  policyTypes: [Ingress]
  ingress:
    - ports:
        - {port: resp}
        - {port: 6479, endPort: 6734} # per core, for Redis Cluster clients
    # Health, metrics and the key API, which uses the same password.
    - ports:
        - {port: http}
---
apiVersion: v1
kind: Service
metadata:
  name: corewheel
  labels:
    app.kubernetes.io/name: corewheel
    app.kubernetes.io/instance: "corewheel"
    app.kubernetes.io/version: "0.4.0"
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: corewheel
    app.kubernetes.io/instance: "corewheel"
  ports:
    - {name: resp, port: 6379, targetPort: resp}
---
apiVersion: v1
kind: Service
metadata:
  name: corewheel-nodes
  labels:
    app.kubernetes.io/name: corewheel
    app.kubernetes.io/instance: "corewheel"
    app.kubernetes.io/version: "0.4.0"
    app.kubernetes.io/component: nodes
spec:
  clusterIP: None
  # Monitoring and operators need access while the server is loading.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: corewheel
    app.kubernetes.io/instance: "corewheel"
  ports:
    - {name: resp, port: 6379, targetPort: resp}
    - {name: http, port: 8379, targetPort: http}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: corewheel
  labels:
    app.kubernetes.io/name: corewheel
    app.kubernetes.io/instance: "corewheel"
    app.kubernetes.io/version: "0.4.0"
spec:
  serviceName: corewheel-nodes
  replicas: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: corewheel
      app.kubernetes.io/instance: "corewheel"
  template:
    metadata:
      labels:
        app.kubernetes.io/name: corewheel
        app.kubernetes.io/instance: "corewheel"
        app.kubernetes.io/version: "0.4.0"
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "8379"
    spec:
      # Service links would add COREWHEEL_* variables, which the server would read as settings.
      enableServiceLinks: false
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 65
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        runAsGroup: 999
        fsGroup: 999
        fsGroupChangePolicy: OnRootMismatch
        # This profile blocks io_uring, so the server uses epoll.
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: corewheel
          image: "corewheel:0.4.0"
          imagePullPolicy: IfNotPresent
          args: [server]
          env:
            - {name: COREWHEEL_REQUIREPASS_FILE, value: /run/secrets/corewheel/password}
            - {name: COREWHEEL_DRAIN_DELAY_S, value: "5"}
          ports:
            - {name: resp, containerPort: 6379}
            - {name: http, containerPort: 8379}
          resources:
            limits:
              cpu: "2"
              memory: 2Gi
            requests:
              cpu: "2"
              memory: 2Gi
          startupProbe:
            # A member may be unready because another one is down. Restarting it would not help.
            httpGet: {path: /readyz, port: http}
            periodSeconds: 5
            failureThreshold: 720
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 5
          livenessProbe:
            httpGet: {path: /livez, port: http}
            failureThreshold: 6
            periodSeconds: 10
            timeoutSeconds: 5
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: temporary, mountPath: /tmp}
            - {name: password, mountPath: /run/secrets/corewheel, readOnly: true}
      volumes:
        - {name: temporary, emptyDir: {}} # SQL sorts and joins that spill
        - name: password
          secret:
            secretName: "corewheel"
            defaultMode: 0440
            items: [{key: "password", path: password}]
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 10Gi}}
