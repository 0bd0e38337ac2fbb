#!/bin/sh
# Replace these two commands with your migrations and your server.
set -eu
python3 /app/shop.py 1
exec python3 /app/receiver.py 3000
