// An edge of federated learning trains the coordinator's model on its own pictures.
import { train } from './model.mjs';
import { serve, training } from './server.mjs';

serve({ '/train': (model) => ({ model: train(model, training), weight: training.length }) });
