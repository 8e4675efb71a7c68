# A file drop: nginx, an application, a worker that shares its uploads, PostgreSQL and redis.
#
#   task-org compose up --wait        (or: docker compose up --wait)
#   curl -d hello MACHINE:8080/note   upload a file
#   curl MACHINE:8080/                list the uploads, with the worker's checksums
#   curl MACHINE:8080/note            download it

x-application: &application
  build: ./app
  init: true
  restart: unless-stopped
  environment:
    PGHOST: db
    PGUSER: postgres
    PGPASSWORD: ${DB_PASSWORD:-example}
    PGCONNECT_TIMEOUT: 2
  volumes:
    - uploads:/uploads
  depends_on:
    db: { condition: service_healthy }
    redis: { condition: service_started }

services:
  nginx:
    image: nginx:1.27
    restart: unless-stopped
    ports:
      - 8080:80
    # For HTTPS on every machine: x-task-org: { domains: [files.example.org] }
    volumes:
      - ./nginx.conf:/etc/nginx/nginx.conf:ro
    depends_on:
      - app

  app:
    <<: *application
    command: busybox httpd -f -p 8000 -h /app

  worker:
    <<: *application
    command: /app/worker

  db:
    image: postgres:17-bookworm
    restart: unless-stopped
    environment:
      POSTGRES_PASSWORD: ${DB_PASSWORD:-example}
    volumes:
      - database:/var/lib/postgresql/data
      - ./schema.sql:/docker-entrypoint-initdb.d/schema.sql:ro
    healthcheck:
      test: pg_isready -h 127.0.0.1 -U postgres
      interval: 2s
      retries: 30

  redis:
    image: redis:7-bookworm
    restart: unless-stopped
    command: redis-server --appendonly yes --appendfsync always --protected-mode no
    volumes:
      - queue:/data

volumes:
  uploads:
  database:
  queue:
