# A project for deploy.sh. Its name is the stack that the token is limited to.
name: shop
services:
  web:
    build: .
    restart: unless-stopped
    ports: ["8080:80"]
    healthcheck:
      test: [CMD, wget, -qO, /dev/null, "http://127.0.0.1/"]
      interval: 2s
