// The worker for the driver in tests/hatchet/driver. It registers the workflows that its settings offer.
import { hatchet, settings, standalone, workflows } from './declare.js';

const offered = settings.offers.map((name) => standalone.get(name) ?? workflows.get(name)!);
const worker = await hatchet.worker(settings.name, { workflows: offered, slots: settings.slots });
await worker.start();
