services:
  web:
    image: busybox:1
    command: httpd -f -h /www
    init: true
    restart: unless-stopped
    ports:
      - 8080:80
    volumes:
      - ./data:/www/notes
      - ./cgi-bin:/www/cgi-bin:ro
    healthcheck:
      test: nc 127.0.0.1 80 -e true
      interval: 2s
