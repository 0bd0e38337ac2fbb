# A second outlog at headquarters, whose log the sites follow. It has no target.
database: catalog.db
http: 127.0.0.1:7119
token: env:ADMIN_TOKEN
read_token: env:READ_TOKEN
capture:
  prices: { columns: all, existing: send, as: price }
