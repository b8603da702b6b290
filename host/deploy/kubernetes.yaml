# A cluster of three nodes. Create its secret first; docs/operate/deployment.md has the commands.
# Give worker nodes no secret, but a token from `quorate cluster invite --role worker`.

# The headless service, whose DNS name lists the nodes as seeds, and leads to unready nodes too.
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
      # The preStop delay, the node's drain of up to ten minutes, and then 30 s for it to exit.
      # An idle node exits at once.
      terminationGracePeriodSeconds: 635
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
            # quorate-0 creates the cluster only if all of these pods answer that they have none.
            # List the pods of the first deployment, and keep the list when you add replicas.
            - --first=quorate-0
            - --initial-nodes=quorate-0,quorate-1,quorate-2
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            # The DNS names of both services and of this pod, for the certificate and the host check.
            # In a namespace that is a number, delete the three names that end with the namespace,
            # because they are not valid host names.
            - name: DOMAIN
              value: $(POD_NAMESPACE).svc.cluster.local
            - name: API_HOSTS
              value: quorate-api,quorate-api.$(POD_NAMESPACE),quorate-api.$(POD_NAMESPACE).svc,quorate-api.$(DOMAIN)
            - name: HEADLESS_HOSTS
              value: quorate,quorate.$(POD_NAMESPACE),quorate.$(POD_NAMESPACE).svc,quorate.$(DOMAIN)
            - name: POD_HOSTS
              value: $(POD_NAME).quorate,$(POD_NAME).quorate.$(POD_NAMESPACE),$(POD_NAME).quorate.$(DOMAIN)
            - name: QUORATE_API_ALLOWED_HOSTS
              value: $(API_HOSTS),$(HEADLESS_HOSTS),$(POD_HOSTS)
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
          lifecycle:
            # A terminating pod gets new connections until every proxy has dropped its endpoint.
            # The built-in `sleep` action would need Kubernetes 1.30.
            preStop:
              exec:
                command: ["/bin/sleep", "5"]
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
