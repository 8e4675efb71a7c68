// Gossip learning (Ormándi, Hegedűs and Jelasity 2013), with models pulled instead of pushed: each replica merges a random
// other replica's model into its own, and trains the result.
import { setTimeout as delay } from 'node:timers/promises';
import { average, randomModel, train } from './model.mjs';
import { call, predictionRoutes, ROUND_MS, serve, training } from './server.mjs';

const others = process.env.EDGES.split(',').toSpliced(Number(process.env.TASKORG_SLOT), 1);
// A model's weight is its age in rounds, so a replica that has just restarted adopts what the others have learned.
let own = { model: randomModel(), weight: 1 };

serve({ ...predictionRoutes('gossip', () => own.model), '/model': () => own });

for (;;) {
  const other = await call(others[Math.floor(Math.random() * others.length)], '/model');
  if (other) own = { model: train(average([own, other]), training), weight: Math.max(own.weight, other.weight) + 1 };
  await delay(ROUND_MS);
}
