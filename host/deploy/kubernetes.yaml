# A cluster of three nodes. Create its secret first; docs/deployment.md has the commands.

# The headless service, whose DNS name lists the nodes as seeds.
apiVersion: v1
kind: Service
metadata:
  name: quorate
spec:
  clusterIP: None
  # Nodes must find each other before they can be ready.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: quorate
  ports:
    - name: api
      port: 7400
    - name: peers
      port: 7401
---
# The service for clients, which leads to ready nodes only.
apiVersion: v1
kind: Service
metadata:
  name: quorate-api
spec:
  selector:
    app.kubernetes.io/name: quorate
  ports:
    - name: api
      port: 7400
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: quorate
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quorate
spec:
  serviceName: quorate
  replicas: 3
  # After a restart of all pods, no pod is ready until a majority runs.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate
  template:
    metadata:
      labels:
        app.kubernetes.io/name: quorate
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        # Otherwise every mount would make the node's key files group-writable.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: quorate
      containers:
        - name: quorate
          image: quorate
          imagePullPolicy: IfNotPresent
          args:
            - node
            - start
            - --dir=/var/lib/quorate/node
            - --secret-file=/etc/quorate/secret
            - --name=$(POD_NAME)
            - --advertise=$(POD_NAME).quorate.$(POD_NAMESPACE).svc
            - --seed=quorate.$(POD_NAMESPACE).svc:7401
            - --first=quorate-0
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: QUORATE_API_ALLOWED_HOSTS
              value: quorate-api,quorate-api.$(POD_NAMESPACE).svc
            - name: QUORATE_PLUGINS_MEMORY_MIB
              value: "1024"
          ports:
            - name: api
              containerPort: 7400
            - name: peers
              containerPort: 7401
          livenessProbe:
            httpGet:
              scheme: HTTPS
              path: /healthz
              port: api
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet:
              scheme: HTTPS
              path: /readyz
              port: api
            periodSeconds: 2
          resources:
            requests:
              cpu: 500m
              memory: 512Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: data
              mountPath: /var/lib/quorate
            - name: secret
              mountPath: /etc/quorate
              readOnly: true
      volumes:
        - name: secret
          secret:
            secretName: quorate
            # Mode 0440.
            defaultMode: 288
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi
