# An application, outlog, and a receiver of its webhooks, each in a container.
#
#   CGO_ENABLED=0 go build -o examples/compose/outlog .     # in the root of the repository
#   cd examples/compose && sudo install -d -o 1000 -g 1000 data
#   echo WEBHOOK_SECRET=whsec_$(openssl rand -base64 32) > .env
#   docker compose up
#
# Application and outlog mount the FOLDER of app.db. A mount of the file alone would hide
# app.db-wal and app.db-shm, through which SQLite's connections see each other, and lose
# commits. Both run as the same user, to whom the file belongs.
services:
  app:
    image: python:3-slim
    user: "1000:1000"
    working_dir: /data
    command: [python, /app/shop.py, "3"]
    environment: [PYTHONPATH=/client]
    volumes:
      - ./data:/data
      - ../python:/app:ro
      - ../../clients/python:/client:ro

  outlog:
    image: debian:stable-slim
    user: "1000:1000"
    working_dir: /data
    command: [/outlog, run, --file, /etc/outlog/outlog.yaml]
    environment: [WEBHOOK_SECRET]
    volumes:
      - ./data:/data
      - ./outlog:/outlog:ro
      - ./outlog.yaml:/etc/outlog/outlog.yaml:ro
    restart: unless-stopped
    stop_grace_period: 30s

  receiver:
    image: python:3-slim
    command: [python, /app/receiver.py, "3000", 0.0.0.0]
    environment: [WEBHOOK_SECRET, PYTHONPATH=/client]
    volumes:
      - ../python:/app:ro
      - ../../clients/python:/client:ro
