// Serves notes on PORT, with Express and Sequelize. `node notes.mjs migrate` creates the tables.
import express from "express";
import { DataTypes, Sequelize } from "sequelize";

const sequelize = new Sequelize(process.env.DATABASE_URL ?? "", { logging: false });
const Note = sequelize.define("note", { title: { type: DataTypes.TEXT, unique: true } });
const Tag = sequelize.define("tag", { name: DataTypes.TEXT });
Note.hasMany(Tag);

const app = express().use(express.json());

app.post("/notes", async ({ body }, response) => {
  const note = await sequelize.transaction(async (transaction) => {
    const [created] = await Note.findOrCreate({ where: { title: body.title }, transaction });
    await Tag.create({ name: "new", noteId: created.get("id") }, { transaction });
    return created;
  });
  response.status(201).json(note);
});

app.get("/notes", async (request, response) => {
  response.json(await Note.findAndCountAll({ include: Tag, order: [["id", "DESC"]], limit: 20 }));
});

if (process.argv[2] === "migrate") await sequelize.sync().then(() => sequelize.close());
else app.listen(Number(process.env.PORT), "127.0.0.1");
