FROM python:3.13-slim
RUN apt-get update && apt-get upgrade --yes
RUN pip install --no-cache-dir flask waitress "psycopg[binary]"
WORKDIR /app
COPY shop.py worker.py ./
CMD ["python3", "-m", "waitress", "--port=8000", "shop:app"]
