-- The shop's tables and items.
CREATE TABLE items (id int PRIMARY KEY, name text NOT NULL, price int NOT NULL, stock int NOT NULL);
CREATE TABLE orders (
  id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
  customer text NOT NULL,
  total int NOT NULL,
  placed timestamptz NOT NULL DEFAULT now()
);
CREATE TABLE shipments (
  id uuid PRIMARY KEY DEFAULT gen_random_uuid(),
  "order" int NOT NULL REFERENCES orders,
  item int NOT NULL REFERENCES items,
  quantity int NOT NULL
);
INSERT INTO items SELECT n, 'item ' || n, n * 10, 1000000 FROM generate_series(1, 50) AS n;
