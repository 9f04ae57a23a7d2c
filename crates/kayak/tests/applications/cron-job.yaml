apiVersion: batch/v1
kind: CronJob
metadata: { name: counter }
spec:
  schedule: "* * * * *"
  timeZone: Europe/Berlin
  jobTemplate:
    spec:
      template:
        spec:
          restartPolicy: OnFailure
          containers: [{ name: count, image: "e2e.local/tools:1", command: [redis-cli, -h, redis, incr, runs] }]
