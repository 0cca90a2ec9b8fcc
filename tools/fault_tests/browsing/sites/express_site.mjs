// The shop of shop.py on Express. Usage, in the directory of recipe.mjs: node express_site.mjs PORT WORKERS
import cluster from "node:cluster";
import { promisify } from "node:util";

const [port, workers] = process.argv.slice(2).map(Number);

async function page(request, response) {
  const { action, name } = request.params;
  const found = { user: request.session.user ?? null, cart: request.session.cart ?? [] };
  const call = (method) => promisify(request.session[method]).call(request.session);
  if (action === "arrive") {
    request.session.cart = [];
  } else if (action === "login") {
    await call("regenerate");
    request.session.user = name;
    await call("save"); // As the guide advises.
  } else if (action === "add" && found.user) {
    request.session.cart = [...found.cart, name];
    await call("save");
  } else if (action === "logout") {
    await call("destroy");
  }
  response.json(found);
}

if (cluster.isPrimary) {
  for (let worker = 0; worker < workers; worker++) cluster.fork();
} else {
  const { app } = await import(`${process.cwd()}/recipe.mjs`);
  app.get("/:action/:name", page);
  app.listen(port, "127.0.0.1", () => console.log("worker ready"));
}
