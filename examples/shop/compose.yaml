services:
  web:
    build: .
    ports: ["8000:8000"]
    environment: &settings
      DATABASE_URL: postgres://shop:${DB_PASSWORD}@db/shop
      SMTP_HOST: mail
    depends_on: [db]
  worker:
    build: .
    command: [python3, worker.py]
    environment: *settings
    depends_on: [web]
  db:
    image: postgres:15
    environment:
      POSTGRES_USER: shop
      POSTGRES_PASSWORD: ${DB_PASSWORD}
    volumes: ["rows:/var/lib/postgresql/data"]
volumes:
  rows:
x-quorate:
  mail: mail:25
