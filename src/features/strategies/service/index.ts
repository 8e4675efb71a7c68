import type { FeatureService } from '../../../services/feature-service.ts';
import type { FeatureContext } from '../../context.ts';

export function createStrategyService(_ctx: FeatureContext, _needs: object): FeatureService {
  return {};
}
