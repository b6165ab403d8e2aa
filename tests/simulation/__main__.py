from tests.simulation.isolation import enter_simulation

enter_simulation()

from tests.simulation.command import main  # noqa: E402 -- the agent must see the simulated kernel

main()
