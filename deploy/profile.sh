# For /etc/profile.d: puts `rewinddb` on the path, and lets root's commands log in as `admin` (docs/deployment.md).
PATH=$PATH:/opt/rewinddb/bin
if [ "$(id -u)" = 0 ]; then
    export REWINDDB_CLIENT_PASSWORD_FILE=/etc/rewinddb/password REWINDDB_CLIENT_TLS_CERT=/etc/rewinddb/ca.pem
fi
