// Federated averaging (McMahan et al. 2017), with one local step in each round.
import { setTimeout as delay } from 'node:timers/promises';
import { average, randomModel } from './model.mjs';
import { call, predictionRoutes, ROUND_MS, serve } from './server.mjs';

const edges = process.env.EDGES.split(',');
let model = randomModel();
let isDamaged = false;

serve({
  ...predictionRoutes('federated', () => (isDamaged ? model.slice(0, 5) : model)),
  // This simulates a fault that only the quality probe can see: the model forgets the digits 5 to 9.
  '/damage': () => {
    isDamaged = true;
    return { isDamaged };
  },
});

for (;;) {
  const updates = await Promise.all(edges.map((address) => call(address, '/train', model)));
  // A round without one of the edges would begin to unlearn its digits.
  if (!updates.includes(undefined)) model = average(updates);
  await delay(ROUND_MS);
}
