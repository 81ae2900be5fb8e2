# What the addons are for: pods that never have enough of a processor, and a notebook whose pages are on a volume.
apiVersion: apps/v1
kind: Deployment
metadata: {name: busy}
spec:
  selector: {matchLabels: {app: busy}}
  template:
    metadata: {labels: {app: busy}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
        - name: busy
          image: busybox:1.37.0
          imagePullPolicy: IfNotPresent
          command: [sh, -c, "while true; do :; done"]
          resources: {requests: {cpu: 50m}, limits: {cpu: 100m}}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: busy}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: busy}
  minReplicas: 1
  maxReplicas: 3
  metrics:
    - type: Resource
      resource: {name: cpu, target: {type: Utilization, averageUtilization: 50}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: notebook}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 1Mi}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: notebook}
spec:
  strategy: {type: Recreate}
  selector: {matchLabels: {app: notebook}}
  template:
    metadata: {labels: {app: notebook}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
        - name: notebook
          image: busybox:1.37.0
          imagePullPolicy: IfNotPresent
          command: [sh, -c, "echo \"$HOSTNAME was here\" | tee -a /data/pages; exec sleep 86400"]
          volumeMounts: [{name: data, mountPath: /data}]
      volumes:
        - name: data
          persistentVolumeClaim: {claimName: notebook}
