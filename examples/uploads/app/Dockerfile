# The application is two shell scripts. They need psql, redis-cli and BusyBox's web server.
FROM postgres:17-bookworm AS tools
COPY --from=redis:7-bookworm /usr/local/bin/redis-cli /usr/local/bin/
COPY --from=busybox:1.36-musl /bin/busybox /usr/local/bin/

# Leaves the database image's volume and entrypoint behind.
FROM scratch
COPY --from=tools / /
COPY files /app/cgi-bin/
COPY worker /app/
