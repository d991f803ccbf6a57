CREATE TABLE orders (id int PRIMARY KEY, item varchar(100) NOT NULL);
