/** In the order in which Compose looks for them. */
export const COMPOSE_FILE_NAMES = ['compose.yaml', 'compose.yml', 'docker-compose.yml', 'docker-compose.yaml'];

/** Written into a project by `compose checkout`. It does not count as a change of a bind. */
export const CHECKOUT_FILE = '.task-org.json';
