export const Chains = () => null;
export const Chain = (_props: { name: string; rest: string[] }) => null;
