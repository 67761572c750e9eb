# Three members of lunode kv. It needs a Secret named lunode; see docs/guide/production.md.
apiVersion: v1
kind: Service
metadata:
  name: lunode-members
spec:
  clusterIP: None
  publishNotReadyAddresses: true # members must find each other before they can be ready
  selector:
    app: lunode
  ports:
    - { name: members, port: 7380 }
---
apiVersion: v1
kind: Service
metadata:
  name: lunode
spec:
  selector:
    app: lunode
  ports:
    - { name: clients, port: 6380 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: lunode
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: lunode
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: lunode
spec:
  serviceName: lunode-members
  replicas: 3
  podManagementPolicy: Parallel # no member is ready before a majority runs
  selector:
    matchLabels:
      app: lunode
  template:
    metadata:
      labels:
        app: lunode
    spec:
      enableServiceLinks: false # the variables for the Service would begin with LUNODE_, as options do
      securityContext:
        runAsNonRoot: true
        fsGroup: 638
        fsGroupChangePolicy: OnRootMismatch
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app: lunode
      containers:
        - name: lunode
          image: lunode
          imagePullPolicy: IfNotPresent
          command: [start-member, kv]
          env:
            - { name: INITIAL_MEMBERS, value: lunode-0 lunode-1 lunode-2 }
            - { name: MEMBER_DOMAIN, value: lunode-members }
            - name: LUNODE_REQUIREPASS
              valueFrom:
                secretKeyRef: { name: lunode, key: password }
            - name: LUNODE_CLUSTER_SECRET
              valueFrom:
                secretKeyRef: { name: lunode, key: cluster-secret }
          ports:
            - { name: clients, containerPort: 6380 }
            - { name: members, containerPort: 7380 }
            - { name: status, containerPort: 9121 }
          readinessProbe:
            httpGet: { path: /readyz, port: status }
            periodSeconds: 2
            timeoutSeconds: 2
          volumeMounts:
            - { name: data, mountPath: /var/lib/lunode }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi
