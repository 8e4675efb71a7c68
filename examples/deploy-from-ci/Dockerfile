FROM busybox
COPY index.html /www/
CMD ["httpd", "-f", "-v", "-h", "/www"]
STOPSIGNAL SIGKILL
