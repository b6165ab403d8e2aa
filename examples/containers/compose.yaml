# The local agent registers these containers as services automatically.
services:
  web:
    image: nginx:alpine
    ports: ["8080:80"]
    labels:
      SERVICE_NAME: web
      SERVICE_TAGS: v1,public
      SERVICE_CHECK_HTTP: /
  cache:
    image: redis:alpine          # registered as `redis`
    ports: ["6379"]
    healthcheck:
      test: redis-cli ping
      interval: 5s
