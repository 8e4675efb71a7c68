create table uploads (name text primary key, sha256 text);
